"""Backup and restore of the whole cluster. `types.archives.backups` explains their words.

archive, catalog                                       the files at a destination; they need only an
                                                       object store
agent, uploader, ownership                             each worker node with a destination; the one
                                                       of
                                                       them that writes
increments, versions                                   what the uploader writes every few seconds
record_files, distributed_upload                       its records; leaders upload them if they are
                                                       many
scheduler, full_backups, expiry                        what it writes and deletes every day
checkpoints                                            a leader's part in a full backup and in a
                                                       drill
verification_scheduler, inventory, verification_store  how the uploader finds corruption, and where
                                                       that
                                                       is kept
workspace, spool, offline_store                        a directory, with records and stores in it
reconstruction, replay_job                             from the files back to stores at a consistent
                                                       cut
restore, repartitioning                                from these stores to those of a new cluster
verification, restore_drill                            trials of that
control_plane                                          for operators
"""
