"""Backup and restore of the whole cluster. `types.backups` explains their words.

archive, catalog                       the files at a destination; they need only an object store
agent, uploader                        each worker with a destination; the one of them that writes
increments, versions                   what the uploader writes every few seconds
full_backups, store_copies, expiry     what it writes and deletes every day
spool, offline_store, reconstruction   from the files back to stores at a consistent cut
restoration, splitting                 from these stores to those of a new cluster
verification, control_plane            for operators
"""
