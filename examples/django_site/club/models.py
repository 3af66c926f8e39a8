"""The club's tables."""

import uuid

from django.db import models


class Member(models.Model):
    email = models.EmailField(unique=True)
    is_welcomed = models.BooleanField(default=False)


class PendingCall(models.Model):
    """A row of the outbox. Its id is the idempotency key of the call."""

    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    service = models.TextField()
    handler = models.TextField()
    argument = models.TextField()
