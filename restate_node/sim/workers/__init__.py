"""Clusters whose handlers run in workers that dial in. `run` is one seed.

    dialing      the workers' port and a dialer, on the simulated network
    processes    a worker or a caller
    shop         the handlers, their calls, and what both observe
    application  the tiny SDK behind ASGI

The link, the port, the pool, the relays and the keeper of releases are those of the product.
"""
