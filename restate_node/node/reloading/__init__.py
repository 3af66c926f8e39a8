"""Changes the settings of a node while it runs.

    configuration file, tokens, SIGHUP ─▶ `reloader` ───────┐
    identity provider ──────────────────▶ `jwks_refresher` ─┴▶ `live_settings` ─▶ all that follows

`config_diff` decides which options change, and `key_files` reads the files that they name. `sighup`
handles the signal.
"""
