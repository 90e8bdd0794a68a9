package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob"
	"github.com/fsouza/fake-gcs-server/fakestorage"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/dump/dumptest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// multipartMegabytes makes one file larger than two parts of an upload.
const multipartMegabytes = 18

// program returns the path of the program that `make build-dump` has built.
func program(t testing.TB) string {
	path, err := filepath.Abs("../../bin/pgha-dump")
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil {
		t.Fatalf("%v: run make build-dump", err)
	}
	return path
}

// startS3 returns the URL of a prefix in an empty bucket. intercept may respond instead of the server.
func startS3(t *testing.T, intercept func(http.ResponseWriter, *http.Request) bool) string {
	backend := s3mem.New()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	s3 := gofakes3.New(backend).Server()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if intercept == nil || !intercept(w, r) {
			s3.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	return "s3://backups/some/dumps?region=test&use_path_style=true&endpoint=" + server.URL
}

func TestBucket_S3(t *testing.T) {
	dumptest.Run(t, program(t), startS3(t, nil), multipartMegabytes)
}

func TestBucket_GCS(t *testing.T) {
	port := pgtest.FreePort(t)
	address := fmt.Sprint("127.0.0.1:", port)
	server, err := fakestorage.NewServerWithOptions(fakestorage.Options{
		Scheme: "http", Host: "127.0.0.1", Port: uint16(port), PublicHost: address,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	server.CreateBucketWithOpts(fakestorage.CreateBucketOpts{Name: "backups"})
	t.Setenv("STORAGE_EMULATOR_HOST", address)
	dumptest.Run(t, program(t), "gs://backups/some/dumps", multipartMegabytes)
}

func TestBucket_Azure(t *testing.T) {
	const account, key = "pgha", "bm90IGEgc2VjcmV0"
	port := strconv.Itoa(pgtest.FreePort(t))
	server := exec.CommandContext(t.Context(), "azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", port,
		"--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry", "--silent")
	server.Dir, server.Env = t.TempDir(), append(os.Environ(), "AZURITE_ACCOUNTS="+account+":"+key)
	if err := server.Start(); err != nil {
		t.Fatalf("%v: run make dumps", err)
	}
	t.Cleanup(func() { _ = server.Wait() })
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		conn, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			conn.Close()
			break
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	connection := fmt.Sprintf("AccountName=%s;AccountKey=%s;BlobEndpoint=http://127.0.0.1:%s/%[1]s", account, key, port)
	client, err := azblob.NewClientFromConnectionString(connection, nil)
	if err == nil {
		_, err = client.CreateContainer(t.Context(), "backups", nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
	dumptest.Run(t, program(t), "azblob://backups/some/dumps", multipartMegabytes)
}

func TestBucket_RefusedRequestsRemoveNoDump(t *testing.T) {
	var refuse atomic.Value // a method and a part of the URL
	refuse.Store("none none")
	f := dumptest.New(t, program(t), startS3(t, func(w http.ResponseWriter, r *http.Request) bool {
		method, part, _ := strings.Cut(refuse.Load().(string), " ")
		if r.Method != method || !strings.Contains(r.URL.String(), part) {
			return false
		}
		_, _ = io.Copy(io.Discard, r.Body) // otherwise the client may see only a reset connection
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, "<Error><Code>AccessDenied</Code><Message>refused by the test</Message></Error>")
		return true
	}))
	f.Server.SQL(t, "CREATE TABLE big AS SELECT sha512(i::text::bytea) FROM generate_series(1, 300000) i")
	good := f.Dump(t, 1)
	for _, request := range []string{"PUT globals", "PUT partNumber=2", "POST uploadId", "PUT manifest", "GET manifest"} {
		refuse.Store(request)
		_, err := f.Client.Dump(t.Context(), f.Source, f.To, 1, func(dump.Progress) {})
		if err == nil || !strings.Contains(err.Error(), "refused by the test") {
			t.Errorf("%s: got %v, want the message of the server", request, err)
		}
		refuse.Store("none none")
		f.Want(t, dumpapi.Complete, good.Name)
		f.Want(t, dumpapi.Incomplete)
	}
	for _, request := range []string{"PUT /", "GET write-check", "GET list-type", "DELETE /"} {
		refuse.Store(request)
		if err := f.Client.Check(t.Context(), f.To); err == nil || !strings.Contains(err.Error(), "refused by the test") {
			t.Errorf("check with %s refused: %v", request, err)
		}
	}
	result, err := f.Client.Dump(t.Context(), f.Source, f.To, 1, func(dump.Progress) {})
	if err != nil || !strings.Contains(result.RetentionError, "refused by the test") {
		t.Errorf("dump without permission to delete: %v, %+v", err, result)
	}
	f.Want(t, dumpapi.Complete, good.Name, result.Name)
}
