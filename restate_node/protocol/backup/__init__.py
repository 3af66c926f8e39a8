"""The decisions of backup and restore. `types.archives.backups` explains their words.

claims         which cluster may write to a destination
series         whether a log still continues what was uploaded
shares         which worker uploads which logs
clock_steps    which times a wrong clock has put in doubt
ranges         which times can be restored, from which full backup, and what may be deleted
due            when a full backup or a verification is due
restore_time   how long a restore would take
window         between which positions the cut for a time lies
cut            the highest positions at which no message between partitions is lost or invented
split          the rows of a partition, divided among several
outlook        the work that a restored partition continues
founding       the first metadata of a restored cluster

Driven by `roles.worker.backup`.
"""
