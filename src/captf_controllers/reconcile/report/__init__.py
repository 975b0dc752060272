"""Turns the results of a reconcile into conditions, events, log lines and metrics."""
