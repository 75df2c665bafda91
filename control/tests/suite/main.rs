//! Tests of all decisions together: scenarios and properties that run the real functions in a small simulated
//! world.

/// Adds a line to a string.
macro_rules! say {
    ($out:expr, $($text:tt)*) => {
        writeln!($out, $($text)*).expect("a string takes everything")
    };
}

mod behaviours;
mod blocking;
mod contents;
mod disk;
mod imports;
mod plans;
mod properties;
mod rollouts;
mod scenarios;
mod sets;
mod updates;
mod volume_histories;
mod volume_scripts;
mod why;
mod words;
mod world;
mod world_volumes;
