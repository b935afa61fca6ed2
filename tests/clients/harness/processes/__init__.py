"""Starts and constrains one process, and damages its disk, files or clock."""
