"""`captf module try`: `trial` applies modules in a local environment. The other modules read its options."""
