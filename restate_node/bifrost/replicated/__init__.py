"""The loglet whose records are on several log servers: its sequencer, reads, seals and repairs."""
