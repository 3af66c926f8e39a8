"""The commands of `restatectl`: one module or package for each noun, loaded when it is chosen."""
