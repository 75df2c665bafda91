//! Parses Dockerfiles.
