"""The request and the result of a Job, as types that the manager and the runner share."""
