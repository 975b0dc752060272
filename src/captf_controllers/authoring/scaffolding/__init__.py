"""`captf module init`: write the files of a new module."""
