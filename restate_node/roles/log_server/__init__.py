"""The log server: stores the records of loglets, and answers for them only after an fsync."""
