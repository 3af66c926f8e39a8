"""A command only makes calls. The web server runs their handlers, now or at its next start."""

from club.signups import sign_up
from django.core.exceptions import ValidationError
from django.core.management import BaseCommand, CommandError


class Command(BaseCommand):
    help = "Adds a member."

    def add_arguments(self, parser) -> None:
        parser.add_argument("email")

    def handle(self, *, email: str, **options) -> None:
        try:
            sign_up(email)
        except ValidationError as error:
            raise CommandError(error.message) from None
        self.stdout.write(f"{email} is a member")
