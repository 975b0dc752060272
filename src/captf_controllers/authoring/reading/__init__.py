"""Reading a Terraform configuration without running Terraform.

`syntax` parses a file, `source` loads a module, and `constraints` parses its types. `data_flow` follows a value
within one module. `call_tree` and `selection` follow it across modules.
"""
