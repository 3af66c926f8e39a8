"""Composition: reads the configuration, joins the cluster, and starts and stops the roles."""
