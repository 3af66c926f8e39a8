"""A Django project with tasks of both kinds. `LIBRARY_HOME` is the directory of its data."""
