"""What the machine and its control groups allow this process: cores, memory and open files. Also
the import of a user's application.
"""
