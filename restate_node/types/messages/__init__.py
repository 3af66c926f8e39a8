"""What nodes and processes send to each other, one file for each conversation. Fields are only
appended. `wire.rpc_catalog` gives each request its number.
"""
