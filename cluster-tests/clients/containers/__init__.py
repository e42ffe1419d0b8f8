"""Tests of the images, the Compose files and the memory limit under Docker."""
