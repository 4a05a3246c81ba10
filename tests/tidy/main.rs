//! Repository-wide checks that the compiler and Clippy cannot perform.

mod chart;
mod cycles;
mod dependencies;
mod source;
mod text;
