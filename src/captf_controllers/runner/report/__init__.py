"""Reports a run to the manager: its result, progress, events and attachments."""
