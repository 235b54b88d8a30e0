//! Tests the edit algorithm against a model that lists the origin of every unit of a file.

use crate::schema::records::Page;
use crate::schema::reject::{OpError, StepResult};
use crate::state::content::draft::edit::{Draft, Packing, PageSource, Part};
use crate::state::content::pages;
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::{
    EMBEDDED_BYTES_MAX, FILE_BYTES_MAX, GROUP_BYTES, INDEX_PAGES_MAX, INLINE_BYTES_MAX,
    PAGE_EXTENTS_MAX, RANGE_ALIGN_BYTES,
};
use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, Extent, PageId, PageRef, Redundancy, Uid};
use proptest::prelude::*;

/// Stored pages; a page's id is its position.
#[derive(Default)]
struct Store {
    pages: Vec<Page>,
    opened: usize,
}

impl PageSource for Store {
    fn open(&mut self, id: PageId) -> StepResult<Page> {
        self.opened += 1;
        Ok(self.pages[id.0 as usize].clone())
    }
}

impl Store {
    fn commit(&mut self, draft: Draft, packing: Packing) -> Vec<PageRef> {
        let size = draft.size();
        let parts = draft.pack(self, packing).unwrap().into_iter();
        let list = parts.map(|part| match part {
            Part::Stored(page) => page,
            Part::Open(extents) => {
                let page = Page { extents };
                assert!(pages::is_valid(&page));
                let described = pages::describe(PageId(self.pages.len() as u64), &page);
                self.pages.push(page);
                described
            }
        });
        let list: Vec<PageRef> = list.collect();
        assert_eq!(list.iter().map(|page| page.bytes).sum::<u64>(), size);
        list
    }

    fn extents(&self, list: &[PageRef]) -> Vec<Extent> {
        let pages = list.iter().map(|page| &self.pages[page.id.0 as usize]);
        let extents = pages.flat_map(|page| &page.extents);
        extents.map(|(extent, _)| extent.clone()).collect()
    }
}

fn chunk(number: u32, len: u64) -> Extent {
    let mut hash = [0; 32];
    hash[..4].copy_from_slice(&number.to_be_bytes());
    Extent::Chunk(ChunkRange::entire(ChunkHash(hash), len as u32))
}

fn draft(extents: &[Extent]) -> Draft {
    Draft::requested(extents, Uid(1)).unwrap()
}

fn chunks(count: u32) -> Draft {
    let extents = (0..count).map(|number| chunk(number, GROUP_BYTES));
    draft(&extents.collect::<Vec<_>>())
}

fn inline(text: &'static str) -> Extent {
    Extent::Inline(Bytes::from_static(text.as_bytes()))
}

fn reason<T: std::fmt::Debug>(result: StepResult<T>) -> Reason {
    match result {
        Err(OpError::Rejected(rejection)) => rejection.reason,
        other => panic!("not rejected: {other:?}"),
    }
}

fn sizes(list: &[PageRef]) -> Vec<u16> {
    list.iter().map(|page| page.extents).collect()
}

/// The model counts in units of half the alignment, so that a cut can be unaligned.
const UNIT: u64 = RANGE_ALIGN_BYTES / 2;

/// Where one unit of a file comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Hole,
    /// Every byte has this value.
    Inline(u8),
    /// A chunk, and the unit's position in it.
    Chunk(ChunkHash, u64),
}

fn units(extents: &[Extent]) -> Vec<Unit> {
    let unit = |extent: &Extent, at: u64| match extent {
        Extent::Hole(_) => Unit::Hole,
        Extent::Inline(data) => Unit::Inline(data[(at * UNIT) as usize]),
        Extent::Chunk(range) => Unit::Chunk(range.chunk.hash, u64::from(range.offset) / UNIT + at),
    };
    let each = extents.iter();
    each.flat_map(|extent| (0..extent.bytes() / UNIT).map(move |at| unit(extent, at)))
        .collect()
}

fn is_unaligned(model: &[Unit], at: usize) -> bool {
    matches!(model.get(at), Some(Unit::Chunk(_, position)) if position % 2 == 1)
}

/// An edit whose positions are per mille of the size, so that they hit files of any size.
#[derive(Clone, Debug)]
enum Step {
    Write(usize, Vec<Extent>),
    Append(Vec<Extent>),
    Resize(usize),
}

fn any_extents() -> impl Strategy<Value = Vec<Extent>> {
    let paged = prop_oneof![
        (1_u64..6).prop_map(|units| Extent::Hole(units * UNIT)),
        (any::<u32>(), 1_u64..6).prop_map(|(number, units)| chunk(number, units * UNIT)),
    ];
    let inline = (any::<u8>(), 1_u64..50).prop_map(|(first, units)| {
        let each = (0..units).map(|at| vec![first ^ at as u8; UNIT as usize]);
        Extent::Inline(each.collect::<Vec<_>>().concat().into())
    });
    prop_oneof![
        3 => prop::collection::vec(paged.clone(), 0..4),
        1 => prop::collection::vec(paged, 100..600),
        2 => prop::collection::vec(inline, 1..3),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0_usize..1_100, any_extents()).prop_map(|(at, data)| Step::Write(at, data)),
        3 => any_extents().prop_map(Step::Append),
        1 => (300_usize..1_200).prop_map(Step::Resize),
    ]
}

/// Applies a step to both. Returns false, with both unchanged, if it is unaligned.
fn apply(store: &mut Store, file: &mut Draft, model: &mut Vec<Unit>, step: &Step) -> bool {
    let mut edited = file.clone();
    let mut expected = model.clone();
    let position = |per_mille: &usize| model.len() * per_mille / 1_000;
    let (result, cuts) = match step {
        Step::Append(data) => {
            expected.extend(units(data));
            (edited.append(draft(data)), vec![])
        }
        Step::Resize(to) => {
            let to = position(to);
            expected.resize(to, Unit::Hole);
            (edited.resize(store, to as u64 * UNIT), vec![to])
        }
        Step::Write(at, data) => {
            let at = position(at);
            let new = units(data);
            let end = at + new.len();
            let cuts = if at == end { vec![] } else { vec![at, end] };
            if at < end {
                expected.resize(expected.len().max(end), Unit::Hole);
                expected[at..end].copy_from_slice(&new);
            }
            (edited.write(store, at as u64 * UNIT, draft(data)), cuts)
        }
    };
    if cuts.iter().any(|at| is_unaligned(model, *at)) {
        assert_eq!(reason(result), Reason::UnalignedEdit);
        return false;
    }
    result.unwrap();
    *file = edited;
    *model = expected;
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn edits_match_the_model(
        commits in prop::collection::vec((prop::collection::vec(any_step(), 1..4), any::<bool>()), 1..12),
    ) {
        let mut store = Store::default();
        let mut list = Vec::new();
        let mut model = Vec::new();
        for (steps, is_upload) in commits {
            let mut file = Draft::stored(&list);
            for step in &steps {
                store.opened = 0;
                apply(&mut store, &mut file, &mut model, step);
                prop_assert!(store.opened <= 2, "an edit opens only the pages at its ends");
            }
            let unpacked = file.clone();
            let packing = if is_upload { Packing::Full } else { Packing::Amortized };
            list = store.commit(file, packing);
            prop_assert!(units(&store.extents(&list)) == model);
            prop_assert!(unpacked.equals(&mut store, &Draft::stored(&list)).unwrap());
        }
    }

    #[test]
    fn inline_edits_match_a_byte_vector(
        edits in prop::collection::vec((0_usize..100, prop::collection::vec(any::<u8>(), 0..40)), 1..20),
    ) {
        let mut store = Store::default();
        let mut file = Draft::default();
        let mut model = Vec::new();
        for (percent, data) in edits {
            let at = model.len() * percent / 99;
            if data.is_empty() {
                model.truncate(at);
                file.resize(&mut store, at as u64).unwrap();
            } else {
                model.splice(at..model.len().min(at + data.len()), data.iter().copied());
                file.write(&mut store, at as u64, draft(&[Extent::Inline(data.into())])).unwrap();
            }
            file = Draft::stored(&store.commit(file, Packing::Amortized));
            prop_assert_eq!(&file.inline(&mut store, INLINE_BYTES_MAX).unwrap().unwrap(), &model);
        }
    }
}

#[test]
fn appended_pages_merge_like_a_binary_counter() {
    let mut store = Store::default();
    let mut list = Vec::new();
    let appends = 3 * PAGE_EXTENTS_MAX + 0b101_1001;
    for _ in 0..appends {
        let mut file = Draft::stored(&list);
        file.append(chunks(1)).unwrap();
        list = store.commit(file, Packing::Amortized);
    }
    assert_eq!(sizes(&list), [256, 256, 256, 64, 16, 8, 1]);
    let written: usize = store.pages.iter().map(|page| page.extents.len()).sum();
    assert!(written <= 5 * appends, "{written} extents");
}

#[test]
fn pages_of_an_upload_are_filled() {
    let mut store = Store::default();
    let mut list = Vec::new();
    for _ in 0..PAGE_EXTENTS_MAX + 7 {
        let mut file = Draft::stored(&list);
        file.append(chunks(1)).unwrap();
        list = store.commit(file, Packing::Full);
    }
    assert_eq!(sizes(&list), [256, 7]);
}

#[test]
fn page_that_overflows_in_the_middle_is_split_in_halves() {
    let mut store = Store::default();
    let before = store.commit(chunks(768), Packing::Full);
    let mut file = Draft::stored(&before);
    let halves = draft(&[900, 901].map(|number| chunk(number, GROUP_BYTES / 2)));
    file.write(&mut store, 300 * GROUP_BYTES, halves).unwrap();
    let after = store.commit(file, Packing::Amortized);
    assert_eq!(sizes(&after), [256, 129, 128, 256]);
    assert_eq!((after[0], after[3]), (before[0], before[2]));
}

#[test]
fn adjacent_holes_become_one() {
    let mut store = Store::default();
    let mut file = draft(&[Extent::Hole(1), Extent::Hole(2), inline("x")]);
    file.resize(&mut store, 10).unwrap();
    file.write(&mut store, 3, draft(&[Extent::Hole(1)]))
        .unwrap();
    let list = store.commit(file, Packing::Amortized);
    assert_eq!(store.extents(&list), [Extent::Hole(10)]);
}

#[test]
fn size_and_pages_are_limited() {
    let mut store = Store::default();
    let too_large = Reason::FileTooLarge;
    let largest = draft(&[Extent::Hole(FILE_BYTES_MAX)]);
    assert_eq!(reason(largest.clone().append(chunks(1))), too_large);
    for offset in [FILE_BYTES_MAX, u64::MAX] {
        let written = largest.clone().write(&mut store, offset, chunks(1));
        assert_eq!(reason(written), too_large);
    }
    assert_eq!(reason(chunks(1).resize(&mut store, u64::MAX)), too_large);
    let wraps = [Extent::Hole(2), Extent::Hole(u64::MAX)];
    assert_eq!(reason(Draft::requested(&wraps, Uid(1))), too_large);

    let full = store.commit(chunks(256), Packing::Full);
    let mut file = Draft::stored(&full.repeat(INDEX_PAGES_MAX));
    file.append(chunks(1)).unwrap();
    assert_eq!(reason(file.pack(&mut store, Packing::Full)), too_large);
}

#[test]
fn malformed_extents_are_rejected() {
    let whole = ChunkRange::entire(ChunkHash([1; 32]), 2 * GROUP_BYTES as u32);
    let coded = ChunkId {
        redundancy: Redundancy { data: 4, parity: 2 },
        ..whole.chunk
    };
    let half = Extent::Inline(vec![1; EMBEDDED_BYTES_MAX as usize / 2].into());
    for extents in [
        vec![Extent::Hole(0)],
        vec![inline("")],
        vec![half.clone(), half, inline("x")],
        vec![Extent::Chunk(ChunkRange { len: 0, ..whole })],
        vec![Extent::Chunk(ChunkRange { len: 7, ..whole })],
        vec![Extent::Chunk(ChunkRange::entire(coded, 7))],
    ] {
        let rejected = reason(Draft::requested(&extents, Uid(1)));
        assert_eq!(rejected, Reason::Invalid(Invalid::Extent));
    }
}

#[test]
fn contents_are_equal_however_they_are_divided() {
    let equals = |one: &[Extent], other: &[Extent]| {
        let equals = draft(one).equals(&mut Store::default(), &draft(other));
        equals.unwrap()
    };
    let whole = chunk(1, GROUP_BYTES + 5);
    let part = |start, end| whole.slice(start, end).unwrap();
    let divided = [
        inline("a"),
        inline("bc"),
        part(0, GROUP_BYTES),
        part(GROUP_BYTES, GROUP_BYTES + 5),
    ];
    assert!(equals(&divided, &[inline("abc"), whole.clone()]));
    assert!(!equals(&divided, &[inline("xbc"), whole.clone()]));
    assert!(!equals(&divided, &[Extent::Hole(3), whole.clone()]));
    assert!(!equals(&divided, &[inline("abc"), chunk(2, whole.bytes())]));
    assert!(!equals(&divided[1..], &divided));
}
