"""Who a node is: its name, its cluster, its generation, and the addresses that reach it."""
