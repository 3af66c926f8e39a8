"""What clients and services do in a run. `catalog` lists the workloads."""
