"""The campaign that gives the processes of a cluster wrong clocks."""
