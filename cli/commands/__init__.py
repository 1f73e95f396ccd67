"""The commands of storectl. Most of them send one admin request, and print its response."""
