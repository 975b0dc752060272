"""The contract between CAPTF and a module: its inputs and variables, its outputs, and the root module that calls it."""
