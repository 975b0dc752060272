"""Disables each condition of the safety rules in turn, and reports those whose absence no test notices."""
