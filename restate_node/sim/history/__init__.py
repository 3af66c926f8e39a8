"""What a run has observed: `events` and the modules beside it declare events, and `recorder` adds
them. Checkers read nothing else.
"""

from restate_node.former_paths import former_names

__getattr__ = former_names(__name__)
