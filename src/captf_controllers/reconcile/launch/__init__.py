"""Starts a Job: chooses its content, prepares its credentials, acquires its leases and creates it."""
