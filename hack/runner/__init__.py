"""`make runner`: the build of the runner as a static executable."""
