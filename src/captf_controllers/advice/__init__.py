"""What a blocked object needs: whether it waits, fails or needs a person, and the recovery options.

Conditions, `captf why`, `captf top` and the alerts share this package. Start reading at `catalog`.
"""
