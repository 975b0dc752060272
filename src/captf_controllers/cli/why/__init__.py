"""``captf why``: explain what an object waits for, since when, and which commands unblock it."""
