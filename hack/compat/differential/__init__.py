"""A differential test of status writes: generated operators run on every release and on the current source."""
