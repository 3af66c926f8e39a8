"""Backup and restore of the whole cluster. `types.archives.backups` defines the terms.

archive, catalog                   access the files at a destination; need only an object store
agent, ownership                   choose the uploader among worker nodes; claim the destination
uploader                           runs on the one node that writes the backup
increments, versions               upload new records, schemas and rule books every few seconds
record_files                       reads the logs into the record files of an increment
distributed_upload                 spreads a large upload over the partition leaders
scheduler, full_backups, expiry    take full backups when they are due, and delete expired files
checkpoints                        uploads a leader's store for a backup, or hashes it for a drill
verification_scheduler, inventory  check regularly for corrupt or missing files
verification_store                 keeps the results of these checks in the metadata store
workspace, spool, offline_store    hold downloaded records and stores in a local directory
reconstruction, replay_job         replay records onto a full backup, up to a consistent cut
restore, repartitioning            turn the rebuilt stores into those of a new cluster
verification, restore_drill        test that a backup can be restored
control_plane                      serves the gRPC API for operators

Beyond the regular writes, the backup makes these requests:

    an interval above 16 MiB   for each leading node, up to 2 writes, 3 reads and a deletion
    checks                     at most 360 listings and about 800 reads an hour
    a new uploader             reads the manifests since the full backup once
    a verification             reads each file of the newest full backup, and each later one
    a full backup              about 10 writes for each partition, and one for each 5 MiB
    expiry                     a deletion for each object, and up to 250 listings per full backup

The cluster stores the result of each verification, but not that of a command with `--from`.
"""
