"""The web UI at `/ui/`: its files in `static/`, and the few routes that only it uses."""
