//! What an operator sees and steers: health, events, space, settings, metrics and the demo.

mod completion;
mod demo;
mod doctor;
mod events;
mod metrics;
mod space;
mod status;
mod steering;
