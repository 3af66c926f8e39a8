"""The nouns of a diagnosis: the facts that nodes report, and the findings that follow."""
