"""`captf module check`: the static checks of a module.

`check`, `portability` and `advice` report `findings`. `provider_table` has the facts about particular providers.
Each other module covers one topic, such as file paths or the lock file.
"""
