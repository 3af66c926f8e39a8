"""What all benchmarks need: processes, a directory, facts about the host, and statistics."""
