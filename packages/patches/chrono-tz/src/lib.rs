//! Nothing: an empty replacement for the crate of this name, which holds all time zones of the world.
//! `display-more` depends on it and names nothing of it.
