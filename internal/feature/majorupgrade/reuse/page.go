package reuse

import (
	"encoding/binary"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Intact copies of a page differ in whatever PostgreSQL changes without WAL or does not restore from it. This file
// removes those parts. The layouts are the same in all supported versions, because pg_upgrade depends on that. A page
// that is not understood is compared more strictly, which at worst causes a needless clone.

// page is a page of a relation, as described in "Database Page Layout" in PostgreSQL's manual.
type page []byte

// Offsets in the page header and in the header of a heap tuple.
const (
	pageFlags, pageLower, pageUpper, pageSpecial, pageVersion, pagePruneXID, pageHeaderSize = 10, 12, 14, 16, 18, 20, 24

	tupleCommandID, tupleCTID, tupleInfomask, tupleHeaderSize = 8, 12, 20, 23
)

// The last two bytes of an index page identify its type. Smaller values belong to a B-tree or to GIN.
const (
	brinMeta, brinMap, brinRegular = 0xF091, 0xF092, 0xF093
	hashPage, gistPage, spgistPage = 0xFF80, 0xFF81, 0xFF82
)

// xminFrozen is the combination of two hint bits in t_infomask that marks a frozen tuple. Unlike them, it is logged.
const xminFrozen = 0x0300

func get16(b []byte, at int) int    { return int(binary.NativeEndian.Uint16(b[at:])) }
func get32(b []byte, at int) uint32 { return binary.NativeEndian.Uint32(b[at:]) }

func put16(b []byte, at, value int) { binary.NativeEndian.PutUint16(b[at:], uint16(value&0xFFFF)) }
func unset(b []byte, at, bits int)  { put16(b, at, get16(b, at)&^bits) }

func (p page) lsn() pgstate.LSN { return pgstate.LSN(get32(p, 0))<<32 | pgstate.LSN(get32(p, 4)) }
func (p page) allVisible() bool { return get16(p, pageFlags)&0x0004 != 0 }

// valid reports whether the page has a plausible header. A page of zeros has none.
func (p page) valid() bool {
	lower := get16(p, pageLower)
	upper := get16(p, pageUpper)
	special := get16(p, pageSpecial)
	ordered := pageHeaderSize <= lower && lower <= upper && upper <= special && special <= len(p)
	return ordered && get16(p, pageVersion)&0xFF00 == len(p)
}

// items yields each line pointer of a valid page, with the item that it points to or nil.
func (p page) items(yield func(pointer uint32, item []byte) bool) {
	for at := pageHeaderSize; at+4 <= get16(p, pageLower); at += 4 {
		pointer := get32(p, at)
		var item []byte
		if start, length := int(pointer&0x7FFF), int(pointer>>17); length > 0 && start+length <= len(p) {
			item = p[start : start+length]
		}
		if !yield(pointer, item) {
			return
		}
	}
}

// allFrozen reports whether every tuple of a valid heap page is frozen.
func (p page) allFrozen() bool {
	const firstNormalXID = 3
	for _, t := range p.items {
		if len(t) >= tupleHeaderSize && get32(t, 0) >= firstNormalXID &&
			get16(t, tupleInfomask)&xminFrozen != xminFrozen {
			return false
		}
	}
	return true
}

// content returns what must be equal on all members, in the storage of buffer. It is empty for an unused page, which
// PostgreSQL may add or initialize without WAL. block is the number of the page in its relation.
func (p page) content(buffer []byte, block int64) []byte {
	out := buffer[:0]
	if !p.valid() {
		for _, b := range p {
			if b != 0 {
				return append(out, p...)
			}
		}
		return out
	}
	out = append(append(out, p[pageLower:pagePruneXID]...), p[get16(p, pageSpecial):]...)
	special, kind := out[pagePruneXID-pageLower:], get16(p, len(p)-2)
	switch short := len(special) == 8; {
	case len(special) == 16 && kind <= gistPage:
		return p.appendHintedIndex(out, special, kind)
	case short && (kind == brinMap || kind == brinMeta): // pd_lower does not cover their content
		return append(out, p[pageHeaderSize:]...)
	case short && kind == spgistPage && get16(special, 0)&0x01 != 0: // the metapage: a magic number, then a cache
		return append(out, p[pageHeaderSize:pageHeaderSize+4]...)
	case short && kind <= 0xFF && kind&0x04 != 0: // a deleted page of GIN
		return append(out[:0], 0x04)
	case get16(p, pageLower) == pageHeaderSize:
		return out[:0]
	case len(special) == 0:
		return p.appendTuples(out, block)
	case short && kind == brinRegular:
		unset(special, 4, 0x01) // BRIN_EVACUATE_PAGE
		return p.appendItems(out)
	}
	return p.appendUsed(out)
}

// appendHintedIndex handles the indexes whose scans mark dead items. special is the copy of the special space in out.
func (p page) appendHintedIndex(out, special []byte, kind int) []byte {
	const flagsAt = 12
	var hasItems bool
	switch flags := get16(special, flagsAt); kind {
	case hashPage:
		if flags&0x0F == 0 { // LH_UNUSED_PAGE
			return out[:0]
		}
		unset(special, flagsAt, 0x80) // LH_PAGE_HAS_DEAD_TUPLES
		hasItems = flags&0x03 != 0    // a bucket or an overflow page
	case gistPage:
		clear(special[:8])            // the LSN of the last split
		unset(special, flagsAt, 0x1C) // F_TUPLES_DELETED, F_FOLLOW_RIGHT, F_HAS_GARBAGE
		hasItems = flags&0x02 == 0    // F_DELETED
	default:
		if flags&0x04 != 0 { // BTP_DELETED: only the links to its siblings matter
			return append(out[:0], special[:8]...)
		}
		clear(special[flagsAt+2:])    // the ID of the last vacuum
		unset(special, flagsAt, 0x60) // BTP_SPLIT_END, BTP_HAS_GARBAGE
		hasItems = flags&0x08 == 0    // BTP_META
	}
	if hasItems {
		return p.appendItems(out)
	}
	return p.appendUsed(out)
}

// appendUsed appends everything between the header and the special space, except the free space.
func (p page) appendUsed(out []byte) []byte {
	return append(append(out, p[pageHeaderSize:get16(p, pageLower)]...),
		p[get16(p, pageUpper):get16(p, pageSpecial)]...)
}

// appendItems appends the items of an index page, without their positions and their LP_DEAD hints.
func (p page) appendItems(out []byte) []byte {
	for pointer, item := range p.items {
		out = append(binary.NativeEndian.AppendUint32(out, pointer>>17), item...)
	}
	return out
}

// appendTuples appends the tuples of a heap page, without their positions, hint bits and command IDs.
func (p page) appendTuples(out []byte, block int64) []byte {
	const speculativeToken = 0xFFFE
	number := 0
	for pointer, item := range p.items {
		number++
		if len(item) < tupleHeaderSize {
			out = binary.NativeEndian.AppendUint32(out, pointer)
			continue
		}
		out = append(binary.NativeEndian.AppendUint32(out, pointer&^0x7FFF), item...)
		tuple := out[len(out)-len(item):]
		clear(tuple[tupleCommandID:tupleCTID])
		ignored := 0xFFF0 // all bits that describe transactions
		if get16(tuple, tupleInfomask)&xminFrozen == xminFrozen {
			ignored &^= xminFrozen
		}
		unset(tuple, tupleInfomask, ignored)
		// left by a failed INSERT ON CONFLICT; replay stores the position
		if get16(tuple, tupleCTID+4) == speculativeToken {
			put16(tuple, tupleCTID, int(block>>16))
			put16(tuple, tupleCTID+2, int(block))
			put16(tuple, tupleCTID+4, number)
		}
	}
	return out
}
