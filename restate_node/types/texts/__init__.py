"""Values as people and clients write them: ids, times, durations and numbers."""
