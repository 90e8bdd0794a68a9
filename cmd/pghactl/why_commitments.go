package main

import (
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// commitments are a member's freeze, vote, promise and synchronous set: a part of its answer to /pgha/why.
type commitments struct {
	Frozen     *frozenView         `json:"frozen,omitempty"`
	LostLeader int64               `json:"lost_leader,omitempty"`
	PromiseMS  int64               `json:"promise_remaining_ms,omitempty"`
	Sync       *restapi.SyncStatus `json:"sync,omitempty"`
}

// frozenView is a member's freeze in order to vote.
type frozenView struct {
	Epoch          uint64            `json:"epoch"`
	LeaderRevision int64             `json:"leader_revision"`
	AgeMS          int64             `json:"age_ms"`
	Proven         bool              `json:"proven"`
	Voted          bool              `json:"voted"`
	Timeline       election.Timeline `json:"timeline,omitempty"`
	LSN            lsnText           `json:"lsn,omitempty"`
}

// lsnText is a position that agents send as a number and this tool prints as a text.
type lsnText election.LSN

// MarshalJSON writes "0/3000060".
func (l lsnText) MarshalJSON() ([]byte, error) { return json.Marshal(election.LSN(l).String()) }

// UnmarshalJSON reads the number.
func (l *lsnText) UnmarshalJSON(data []byte) error {
	var n uint64
	if _, err := fmt.Sscan(string(data), &n); err != nil {
		return fmt.Errorf("position %s: %w", data, err)
	}
	*l = lsnText(n)
	return nil
}

func (b commitments) print(w io.Writer) {
	span := func(ms int64) time.Duration { return roundDuration(time.Duration(ms) * time.Millisecond) }
	if f := b.Frozen; f != nil {
		text := fmt.Sprintf("for %s against the leader key of revision %d (epoch %d)", span(f.AgeMS), f.LeaderRevision, f.Epoch)
		switch {
		case !f.Proven:
			text += "; that nothing arrives any more is not proven yet"
		default:
			text += fmt.Sprintf("; its WAL ends at %s on timeline %d", election.LSN(f.LSN), f.Timeline)
		}
		if f.Voted {
			text += "; vote cast"
		} else {
			text += "; no vote yet"
		}
		paragraph(w, "  frozen  ", text)
	}
	if b.LostLeader != 0 {
		paragraph(w, "  lost  ", fmt.Sprintf("neither agent nor server of the holder of the leader key (revision %d) answers this member", b.LostLeader))
	}
	if b.PromiseMS > 0 {
		paragraph(w, "  promised  ", fmt.Sprintf("not to race for the leader key for another %s", span(b.PromiseMS)))
	}
	if s := b.Sync; s != nil {
		text := cluster.QuorumConfig{Sets: []cluster.VoterSet{{Voters: s.Voters, Wait: s.Wait, Quorum: s.Quorum}}}.Sentence()
		if s.InForce != "yes" {
			text += "; that PostgreSQL goes by this is not proven yet"
		}
		paragraph(w, "  synchronous  ", text)
	}
}
