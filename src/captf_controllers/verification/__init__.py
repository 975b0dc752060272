"""Establishes whether a Job's access and settings can see the object's resources."""
