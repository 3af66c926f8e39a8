"""Bytes: encoders and decoders for frames, records, metadata objects and the service protocol.
Pure functions. A decoder distrusts its input.
"""
