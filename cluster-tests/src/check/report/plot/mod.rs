//! Small plots as SVG text.
//!
//! Each plot is a self-contained SVG element, readable in light and dark themes.

mod distribution;
mod line;
mod scale;
mod svg;

pub use distribution::{Sample, ecdf, histogram};
pub use line::{Band, LinePlot, Series};
pub(crate) use line::{LEFT, RIGHT, WIDTH, frame, legend, path};
pub use scale::{Scale, Unit};
pub use svg::{STYLE, Svg, escape};

#[cfg(test)]
pub(crate) mod tests;
