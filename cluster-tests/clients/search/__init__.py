"""Runs outside suites and real libraries against the search commands."""
