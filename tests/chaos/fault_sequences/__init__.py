"""A model of one VM with a disk and a DNS record, in which the real rule for "not found" makes every decision."""
