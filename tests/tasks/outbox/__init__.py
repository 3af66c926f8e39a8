"""The site and the programs of `test_outbox`."""
