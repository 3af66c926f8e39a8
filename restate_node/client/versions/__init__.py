"""Which version of the application this process runs.

source_digest      derives the version from the source tree
loaded_code        checks that the loaded code matches those files
code_version       computes the version while the node starts
replay_log_filter  drops the SDK's tracebacks while a node checks this code against journals
"""
