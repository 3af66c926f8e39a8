"""Builds the services that the admin API, the workers' port and an embedded node share."""
