//! Repository-wide checks that the compiler and Clippy cannot perform.

mod chart;
mod cycles;
mod dependencies;
mod links;
mod source;
mod text;
