//! Scans a collection page by page, for `SSCAN` and `HSCAN`.
//!
//! The scan runs from back to front, and the cursor is the number of positions left. A removal only
//! moves the last element to a lower position, so an element that exists during the whole scan is
//! returned at least once.

use bytes::Bytes;

use crate::command::Reply;
use crate::command::glob::Glob;
use crate::command::scan::Page;
use crate::keyspace::answer::LazyReply;

/// Collections up to this size are returned in one page regardless of `COUNT`. Source: Redis 7.2,
/// `hash-max-listpack-entries`, `set-max-listpack-entries`.
pub(crate) const ONE_PAGE_MAX: usize = 128;

/// Returns one page of a collection of `len` elements. `element` returns the reply items for a
/// position; the first one is matched against the pattern.
pub(crate) fn scan_page<const N: usize>(
    request: &Page,
    len: usize,
    is_one_page: bool,
    element: impl Fn(usize) -> Option<[Bytes; N]> + Send + 'static,
) -> LazyReply {
    let (from, to) = if is_one_page {
        (0, len)
    } else {
        let remaining = usize::try_from(request.cursor).ok().filter(|remaining| *remaining > 0);
        let to = remaining.map_or(len, |remaining| remaining.min(len));
        (to.saturating_sub(usize::try_from(request.count).unwrap_or(usize::MAX)), to)
    };
    let pattern = request.pattern.clone();
    let is_match = move |items: &[Bytes; N]| {
        let name = items.first().map_or(&b""[..], |name| &name[..]);
        pattern.as_ref().is_none_or(|pattern| Glob::of_names(pattern).matches(name))
    };
    let elements = (from..to).flat_map(move |step| {
        let pos = if is_one_page { step } else { to - 1 - (step - from) };
        let items = element(pos).filter(&is_match);
        items.map_or([const { None }; N], |items| items.map(|word| Some(Reply::Bulk(word))))
    });
    page(from as u64, elements)
}

pub(crate) fn page(
    next: u64,
    items: impl Iterator<Item = Option<Reply>> + Send + 'static,
) -> LazyReply {
    let next = Reply::Bulk(Bytes::from(next.to_string()));
    let finish = |mut replies: Vec<Reply>| {
        let next = replies.pop().unwrap_or(Reply::Nil);
        Reply::Array(vec![next, Reply::Array(replies)])
    };
    LazyReply::new(finish, items.chain(std::iter::once(Some(next))))
}
