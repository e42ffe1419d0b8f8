"""The tests of the Helm chart."""
