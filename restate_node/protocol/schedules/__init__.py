"""The decisions about schedules: which definitions are valid, and when and how they run."""
