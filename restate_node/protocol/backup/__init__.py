"""The decisions of backup and restore. `types.archives.backups` explains their words.

ownership          which cluster may write to a destination
log_continuity     whether a log still continues what was uploaded
upload_assignment  which worker node uploads which logs
clock_steps        which times a wrong clock has put in doubt
recovery_windows   which times can be restored, from which full backup, and what may be deleted
scheduling         when a full backup or a verification is due
restore_time       how long a restore would take
cut_bounds         between which positions the cut for a time lies
consistent_cut     the highest positions at which no message between partitions is lost or invented
split              the rows of a partition, divided among several
pending_work       the work that a restored partition continues
initial_metadata   the first metadata of a restored cluster

Driven by `roles.worker.backup`.
"""
