"""A Job's part of the rule for "not found" in docs/missing-resources.md. `captf_controllers.missing` has the rest.

A Job lists its missing resources in the state (`entries`), and changes nothing until the manager has released them
(`judgement`).
"""
