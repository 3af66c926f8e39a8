"""`restatectl`. The modules here declare commands and read their arguments.

commands/  one module for each noun
client/    connections to nodes
edits/     changes of metadata objects
output/    tables, JSON and progress
"""
