"""Leaks and wrong replies over a long run."""
