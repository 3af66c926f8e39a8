"""SQL over the tables of a cluster. `engine` is the entry; DataFusion runs in a child process."""
