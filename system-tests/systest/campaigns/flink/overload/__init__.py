"""The campaign that floods a cluster with puts and submissions."""
