"""The admin role. The modules here change deployments, invocations, state, rules and schedules;
the folders serve them to clients, or control the cluster.

    controller/  places logs and partitions
    rest/        the admin API
    grpc/        the services behind `restatectl`
    sql/         queries
    ui/          the web UI
"""
