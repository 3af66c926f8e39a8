"""The site and the programs of `test_django_outbox`."""
