"""One module for each operation of a Job. `commands` has the Terraform commands that they share."""
