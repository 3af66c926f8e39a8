"""The commands of `restatectl`. A module is loaded only when one of its commands runs."""
