package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgha/pgha/internal/election"
)

// A reader of the write-ahead log on disk, for the three questions that decide about a rewind:
// where a record ends, where the valid log ends, and how many commits lie beyond a point. It
// believes a record only if its checksum, its back link and its pages agree.

var (
	// errNoRecord says that no valid record begins at a position: the log ends there.
	ErrNoRecord = errors.New("no valid record")
	// errNoSegment says that the file that would hold a position is not here.
	ErrNoSegment = errors.New("the segment is not in pg_wal")
)

const (
	ShortHeaderSize  = 24
	LongHeaderSize   = 40
	recordHeaderSize = 24
	chunkSize        = 1 << 18
	maxRecordSize    = 1 << 30

	flagContinuation = 0x0001
	flagLongHeader   = 0x0002
	flagOverwrite    = 0x0008

	rmgrXLOG = 0
	rmgrXact = 1

	xlogCheckpointShutdown = 0x00
	xlogSwitch             = 0x40
	xactOpMask             = 0x70
	xactCommit             = 0x00
	xactPrepare            = 0x10
	xactCommitPrepared     = 0x30
)

// walRecord is the header of one record and where it lies.
type Record struct {
	Start, End, Prev election.LSN
	Rmgr, Info       uint8
	XID              uint32
}

// isCommit says whether the record commits a transaction, or promises somebody that it can be committed.
func (r Record) isCommit() bool {
	op := r.Info & xactOpMask
	return r.Rmgr == rmgrXact && (op == xactCommit || op == xactPrepare || op == xactCommitPrepared)
}

type Reader struct {
	dir     string
	segSize uint64
	block   uint64
	sysID   uint64
	spans   []Span // newest first

	chunk     []byte
	chunkAt   uint64
	Interrupt func() error // if set, what ends the reading of a log that may be long
}

// newWALReader reads the log of a timeline with the given ancestors.
func NewReader(dir string, c ControlData, tl election.Timeline, h election.History) (*Reader, error) {
	size, block := uint64(c.WALSegmentSize), uint64(c.WALBlockSize)
	if block < 512 || size < block || size%block != 0 || size&(size-1) != 0 || block&(block-1) != 0 {
		return nil, fmt.Errorf("wal: segment size %d, block size %d: not plausible", size, block)
	}
	r := &Reader{dir: dir, segSize: size, block: block, sysID: c.SystemID, spans: Spans(tl, h)}
	slices.Reverse(r.spans)
	return r, nil
}

// firstIn is where in a page the first record begins: after what is left of one from the page before.
func firstIn(page []byte, header uint64) uint64 {
	if binary.LittleEndian.Uint16(page[2:])&flagContinuation == 0 {
		return header
	}
	return header + (uint64(binary.LittleEndian.Uint32(page[16:]))+7)&^7
}

// load reads the chunk of a segment file that holds the position. Like the server it takes the
// file of the newest timeline that reaches back to this segment: the segment in which a timeline
// began holds a copy of what its parent wrote there.
func (r *Reader) load(at uint64) error {
	size := min(uint64(chunkSize), r.segSize)
	start := at / size * size
	if r.chunk != nil && r.chunkAt == start {
		return nil
	}
	if r.Interrupt != nil {
		if err := r.Interrupt(); err != nil {
			return err
		}
	}
	for _, name := range r.Files(at) {
		f, err := os.Open(filepath.Join(r.dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if r.chunk == nil {
			r.chunk = make([]byte, size)
		}
		r.chunkAt = start
		n, _ := f.ReadAt(r.chunk, int64(start%r.segSize)) // it has an error if it is not all
		if uint64(n) != size {
			r.chunk = nil
			return errors.Join(fmt.Errorf("%w: %s is short", ErrNoRecord, filepath.Base(f.Name())), f.Close())
		}
		return f.Close()
	}
	return fmt.Errorf("%w: %s", ErrNoSegment, election.LSN(at))
}

// files are those that may hold a position: one for each timeline that reaches into its segment, the newest first.
func (r *Reader) Files(at uint64) (names []string) {
	for _, span := range r.spans {
		if uint64(span.Begin)/r.segSize <= at/r.segSize {
			names = append(names, FileName(span.Timeline, at, r.segSize))
		}
	}
	return names
}

// page gives the page that begins at the position, after checking its header, and the header's size.
func (r *Reader) page(at uint64) (page []byte, header uint64, err error) {
	if err := r.load(at); err != nil {
		return nil, 0, err
	}
	off := at - r.chunkAt
	p := r.chunk[off : off+r.block]
	le := binary.LittleEndian
	info := le.Uint16(p[2:])
	if le.Uint16(p) == 0 || le.Uint64(p[8:]) != at {
		return nil, 0, fmt.Errorf("%w: page %s was not written", ErrNoRecord, election.LSN(at))
	}
	header = ShortHeaderSize
	if at%r.segSize == 0 {
		header = LongHeaderSize
		if le.Uint64(p[24:]) != r.sysID || uint64(le.Uint32(p[32:])) != r.segSize {
			return nil, 0, fmt.Errorf("%w: page %s is of another system", ErrNoRecord, election.LSN(at))
		}
	}
	if (info&flagLongHeader != 0) != (header == LongHeaderSize) {
		return nil, 0, fmt.Errorf("%w: page %s has the wrong header", ErrNoRecord, election.LSN(at))
	}
	return p, header, nil
}

// overwrittenError says that a record was given up half-written; the log goes on at Next.
type overwrittenError struct{ Next election.LSN }

func (e *overwrittenError) Error() string { return "the record was overwritten" }

// record reads the record that begins at the position, which may also be the start of a page.
func (r *Reader) Record(at election.LSN) (Record, error) {
	pos := uint64(at)
	pageAt := pos / r.block * r.block
	p, header, err := r.page(pageAt)
	if err != nil {
		return Record{}, err
	}
	if pos == pageAt {
		if binary.LittleEndian.Uint16(p[2:])&flagContinuation != 0 {
			return Record{}, fmt.Errorf("%w: %s continues another record", ErrNoRecord, at)
		}
		pos += header
	}
	if pos < pageAt+header || pos%8 != 0 {
		return Record{}, fmt.Errorf("%w: %s cannot be the start of one", ErrNoRecord, at)
	}
	start := pos
	length := uint64(binary.LittleEndian.Uint32(p[pos-pageAt:]))
	if length < recordHeaderSize || length > maxRecordSize {
		return Record{}, fmt.Errorf("%w: at %s a length of %d", ErrNoRecord, at, length)
	}
	head := make([]byte, 0, recordHeaderSize)
	table := crc32.MakeTable(crc32.Castagnoli)
	crc := uint32(0)
	for left := length; ; {
		part := p[pos-pageAt:]
		part = part[:min(left, uint64(len(part)))]
		left -= uint64(len(part))
		pos += uint64(len(part))
		n := min(len(part), recordHeaderSize-len(head))
		head = append(head, part[:n]...)
		crc = crc32.Update(crc, table, part[n:])
		if left == 0 {
			break
		}
		if pageAt, pos, p, err = r.continued(pos, left); err != nil {
			return Record{}, err
		}
	}
	crc = crc32.Update(crc, table, head[:20])
	if crc != binary.LittleEndian.Uint32(head[20:]) {
		return Record{}, fmt.Errorf("%w: at %s: the checksum does not match", ErrNoRecord, at)
	}
	return r.finishRecord(head, start, pos), nil
}

// continued steps over the header of the next page of a record of which left bytes are missing.
func (r *Reader) continued(at, left uint64) (pageAt, pos uint64, page []byte, err error) {
	p, header, err := r.page(at)
	if err != nil {
		return 0, 0, nil, err
	}
	le := binary.LittleEndian
	info := le.Uint16(p[2:])
	if info&flagOverwrite != 0 {
		return 0, 0, nil, &overwrittenError{Next: election.LSN(at)}
	}
	if info&flagContinuation == 0 || uint64(le.Uint32(p[16:])) != left {
		return 0, 0, nil, fmt.Errorf("%w: page %s does not continue it", ErrNoRecord, election.LSN(at))
	}
	return at, at + header, p, nil
}

func (r *Reader) finishRecord(head []byte, start, end uint64) Record {
	le := binary.LittleEndian
	rec := Record{
		Start: election.LSN(start),
		Prev:  election.LSN(le.Uint64(head[8:])),
		XID:   le.Uint32(head[4:]),
		Info:  head[16],
		Rmgr:  head[17],
	}
	end = (end + 7) &^ 7
	if rec.Rmgr == rmgrXLOG && rec.Info&0xF0 == xlogSwitch {
		// The rest of the segment is left empty after a switch.
		end = (end + r.segSize - 1) / r.segSize * r.segSize
	}
	rec.End = election.LSN(end)
	return rec
}

// walScan is what scanning the log found.
type ScanResult struct {
	End     election.LSN // end of the last valid record
	Records int
	Commits int  // of records that start at or after the given point
	Stopped bool // by the limit, not by the end of the log
}

// scan reads on from a record's start until the log ends, or limit bytes are read. Commits are
// counted from countFrom on. It fails if there is no valid record at the start.
func (r *Reader) Scan(from, countFrom election.LSN, limit uint64) (ScanResult, error) {
	out := ScanResult{End: from}
	prev := election.LSN(0)
	for at := from; ; {
		rec, err := r.Record(at)
		if over, ok := errors.AsType[*overwrittenError](err); ok {
			at, prev = over.Next, 0
			continue
		}
		if err == nil && prev != 0 && rec.Prev != prev {
			err = fmt.Errorf("%w: at %s: the back link does not match", ErrNoRecord, at)
		}
		if errors.Is(err, ErrNoRecord) || errors.Is(err, ErrNoSegment) {
			if out.Records == 0 {
				return out, err
			}
			return out, nil
		}
		if err != nil {
			return out, err
		}
		out.Records++
		out.End = rec.End
		if rec.Start >= countFrom && rec.isCommit() {
			out.Commits++
		}
		if uint64(rec.End-from) > limit {
			out.Stopped = true
			return out, nil
		}
		at, prev = rec.End, rec.Start
	}
}

// ShutdownCheckpointEnd returns the end of the shutdown checkpoint record that pg_control points
// to: where the log of a cleanly stopped primary ends, and what its successor must have received
// (row H-082). It is an error if the last checkpoint is not a shutdown checkpoint.
func ShutdownCheckpointEnd(dir string, c ControlData) (election.LSN, error) {
	// An older timeline's history is not needed to read one record of the current one.
	r, err := NewReader(dir, c, c.Timeline, nil)
	if err != nil {
		return 0, err
	}
	rec, err := r.Record(c.Checkpoint)
	if err != nil {
		return 0, fmt.Errorf("shutdown checkpoint at %s: %w", c.Checkpoint, err)
	}
	if rec.Rmgr != rmgrXLOG || rec.Info&0xF0 != xlogCheckpointShutdown {
		return 0, fmt.Errorf("checkpoint at %s: is not a shutdown checkpoint", c.Checkpoint)
	}
	return rec.End, nil
}

// recordBefore finds where a record begins in the last pages before a position, no further back than to the least.
func (r *Reader) RecordBefore(known, least election.LSN) (election.LSN, bool) {
	if known <= least {
		return 0, false
	}
	for at := uint64(known-1) / r.block * r.block; at > uint64(least); at -= r.block {
		page, header, err := r.page(at)
		if err != nil {
			return 0, false
		}
		next := firstIn(page, header)
		begin := election.LSN(at + next)
		if next >= r.block || begin >= known {
			continue
		}
		_, err = r.Record(begin)
		return begin, err == nil
	}
	return 0, false
}

// bytes reads raw WAL from pg_wal.
func (r *Reader) Bytes(from, to election.LSN) ([]byte, error) {
	out := make([]byte, 0, to-from)
	for at := uint64(from); at < uint64(to); {
		if err := r.load(at); err != nil {
			return nil, err
		}
		part := r.chunk[at-r.chunkAt:]
		part = part[:min(uint64(len(part)), uint64(to)-at)]
		out = append(out, part...)
		at += uint64(len(part))
	}
	return out, nil
}

// SegmentSize returns the size of a WAL segment in bytes.
func (r *Reader) SegmentSize() uint64 { return r.segSize }

// Timeline returns the newest timeline that the reader follows.
func (r *Reader) Timeline() election.Timeline { return r.spans[0].Timeline }
