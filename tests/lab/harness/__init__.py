"""Shared code for the lab scenarios."""
