"""What a run has observed: `events` and the modules beside it declare events, and `recorder` adds
them. Checkers read nothing else.
"""
