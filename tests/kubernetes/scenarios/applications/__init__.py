"""Checks of applications' pods: their sidecars, their start and their number."""
