"""The folder that precedes a program's PYTHONPATH. It must hold no module that the program could import."""
