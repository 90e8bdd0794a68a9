package feature

import (
	"fmt"
	"os/exec"
	"syscall"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// startEtcd starts a single etcd server and returns a store on it.
func startEtcd(t *testing.T) dcs.Store {
	t.Helper()
	client := fmt.Sprintf("http://127.0.0.1:%d", pgtest.FreePort(t))
	peer := fmt.Sprintf("http://127.0.0.1:%d", pgtest.FreePort(t))
	cmd := exec.Command("etcd", "--data-dir", t.TempDir(), "--unsafe-no-fsync",
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	store, err := etcd.New(etcd.Options{Endpoints: []string{client}, BasePath: "/service/demo", Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	pgtest.Wait(t, "etcd to respond", func() (bool, string) {
		_, err := store.Load(t.Context())
		return err == nil, fmt.Sprint(err)
	})
	return store
}

func TestOperation_LifecycleOnEtcd(t *testing.T) {
	pgtest.NeedSystem(t)
	store := startEtcd(t)
	waitFor := func(id uint64, condition func(Record) bool) {
		t.Helper()
		pgtest.Wait(t, "the operation's record to change", func() (bool, string) {
			r, err := NewRecords(store).Get(t.Context(), id)
			return err == nil && condition(r), fmt.Sprintf("%+v, %v", r, err)
		})
	}
	first, second := newAgent(t, store, "a"), newAgent(t, store, "a")
	for _, a := range []*testAgent{first, second} {
		a.AddOperation(Operation{Kind: "work", Resumable: true, Run: twoSteps})
	}
	updates := store.Watch(t.Context())
	before := <-updates

	stop := first.run(t)
	if n := startConcurrently(t, first, "work"); n != 1 {
		t.Fatalf("%d concurrent requests were accepted, want 1", n)
	}
	waitFor(1, func(r Record) bool { return r.Checkpoint != nil })
	stop()
	second.run(t)
	waitFor(1, func(r Record) bool { return r.Status == Succeeded && r.Attempts == 2 })

	id := second.start(t, "work")
	waitFor(id, func(r Record) bool { return r.Status == Running })
	if _, err := NewRecords(store).Cancel(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	waitFor(id, func(r Record) bool { return r.Status == Canceled })

	if after := <-updates; !after.OnlyOperationsChanged(before) {
		t.Errorf("the records would wake the decision loop: %+v", after)
	}
}
