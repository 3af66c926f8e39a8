"""One invariant in each file. A checker reads only the history, and shares no code with nodes."""
