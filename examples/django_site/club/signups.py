"""What the view and the command share."""

from django.core.validators import validate_email
from django.db import transaction

from club.models import Member
from club.outbox import send_on_commit


@transaction.atomic
def sign_up(email: str) -> None:
    """Add a member, who gets one welcome. Raises ValidationError."""
    validate_email(email)
    _, is_new = Member.objects.get_or_create(email=email)
    if is_new:
        send_on_commit("Members", "welcome", email)
