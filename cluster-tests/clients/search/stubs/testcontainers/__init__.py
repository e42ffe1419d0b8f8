"""Stands in for the library of this name. Every container is the server under test."""
