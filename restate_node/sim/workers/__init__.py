"""Clusters whose handlers run in workers that dial in. `run` is one seed.

    dialer       the workers' port and a dialer, on the simulated network
    processes    a worker or a caller
    shop         the handlers, their calls, and what both observe
    moves        planned moves of leaders while replicas lag
    rollouts     rolling updates under load, and how long calls wait
    application  the fake SDK behind ASGI

The link, the port, the pool, the relays and the release reconciler are those of the product.
"""
