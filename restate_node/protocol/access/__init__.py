"""Decides who sent a request, and whether that caller may do what it asks. `access` drives it.

credentials           the token in the headers of a request
keyring               token or network ─▶ principal
claims                the claims of a JWT ─▶ principal
principals            principal and role ─▶ allowed, 401 or 403
unknown_credentials   a token or key that the node lacks ─▶ 503 for a while, then 401
denial_sampling       which refusals the log gets
exposure              whether the port for nodes leads around all this
"""
