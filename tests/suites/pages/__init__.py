"""The commands and links in the documentation."""
