package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// saveScript takes a step, the previous step and three mounts. It prints each acknowledged file.
const saveScript = `step=$1 previous=$2; shift 2
save() { yes "$2" | head -c "$3" | dd of="$1/$2$4" bs=1M conv=fsync status=none; }
mkdir "$1/$step" || exit 1
save "$1" "$step/0" 600000 && echo "$step/0" & a=$!
save "$2" "$step/1" 600000 .tmp && mv "$2/$step/1.tmp" "$2/$step/1" && echo "$step/1" & b=$!
save "$3" "$step/2" 1000 && echo "$step/2" & c=$!
wait $a && wait $b && wait $c || { wait; exit 1; }
printf "$step" | dd of="$2/latest" conv=fsync status=none || exit 1
[ -z "$previous" ] || rm -r "$3/$previous"
exit 0`

// A bucketAuditor checks the newest checkpoint after every change to the bucket.
type bucketAuditor struct {
	next http.Handler
	s3   *minio.Client

	mu              sync.Mutex // serializes changes with their checks
	stored          map[string]bool
	latest          string
	changes, broken int
}

func (a *bucketAuditor) get(name string) string {
	obj, err := a.s3.GetObject(context.Background(), bucket, "run/"+name, minio.GetObjectOptions{})
	if err != nil {
		return ""
	}
	defer obj.Close()
	data, _ := io.ReadAll(obj) // a missing object is empty
	return string(data)
}

func (a *bucketAuditor) intact(shard string) bool {
	size := 600_000
	if strings.HasSuffix(shard, "/2") {
		size = 1000
	}
	return a.get(shard) == strings.Repeat(shard+"\n", size/len(shard))[:size]
}

func (a *bucketAuditor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, query := strings.TrimPrefix(r.URL.Path, "/"+bucket+"/run/"), r.URL.Query()
	if r.Method == http.MethodGet || r.Method == http.MethodHead || strings.HasPrefix(name, ".shardwell-") ||
		query.Has("uploads") || (query.Has("uploadId") && r.Method != http.MethodPost) {
		a.next.ServeHTTP(w, r)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if r.Method == http.MethodDelete && a.intact(name) {
		a.stored[name] = true
	}
	defer func() { // also if the client has died
		latest := a.get("latest")
		if latest < a.latest || (latest != "" && !(a.intact(latest+"/0") && a.intact(latest+"/1") && a.intact(latest+"/2"))) {
			say("checkpoint %q is broken after %s %s", latest, r.Method, name)
			a.broken++
		}
		a.latest, a.changes = latest, a.changes+1
	}()
	a.next.ServeHTTP(w, r.WithContext(context.WithoutCancel(r.Context())))
}

// A killRun is a job that saves checkpoints on three nodes.
type killRun struct {
	*cluster.Cluster
	rng          *rand.Rand
	dirs         []string
	steps        int
	newest       string // the last step that was saved completely
	acknowledged []string
}

func (k *killRun) save() {
	k.steps++
	step := fmt.Sprintf("%05d", k.steps)
	out, err := exec.Command("bash", append([]string{"-c", saveScript, "save", step, k.newest}, k.dirs...)...).Output()
	k.acknowledged = append(k.acknowledged, strings.Fields(string(out))...)
	if err == nil {
		k.newest = step
	}
}

// kill kills a daemon during a save or its upload. With wipe, the node also loses its disk.
func (k *killRun) kill(wipe bool) error {
	start := time.Now()
	k.save()
	delay, i := time.Duration(k.rng.Int64N(int64(time.Since(start))*3/2)), k.rng.IntN(len(k.Nodes))
	var job sync.WaitGroup
	job.Go(k.save)
	time.Sleep(delay)
	n := k.Nodes[i]
	if !wipe {
		defer job.Wait()
		return errors.Join(n.Crash(), n.Start(), k.WaitMembers(len(k.Nodes)))
	}
	err := errors.Join(n.Crash(), n.Keeper.Kill())
	job.Wait() // before the mount is detached, which would expose the directory below it
	// The guarantee covers one lost node, so the upload must finish before the next loss.
	err = errors.Join(err, n.Kill(), n.Wipe(), awaitUpload(k.Cluster, k.dirs[(i+1)%len(k.dirs)]), n.StartKeeper(), n.Start())
	if err == nil {
		_, err = mountCheckpoints(n)
	}
	return err
}

func (b *bench) checkpointKills() error {
	return with(cluster.Options{Nodes: 3, Keeper: true, Flags: []string{"--restart-grace", "5s"}}, func(c *cluster.Cluster) (err error) {
		a := &bucketAuditor{next: c.Origin.Next, stored: make(map[string]bool)}
		a.s3, err = c.Origin.Client()
		if err != nil {
			return err
		}
		c.Origin.Next = a
		c.Origin.SetProfile(origin.Profile{FirstByte: 2 * time.Millisecond})
		k := &killRun{Cluster: c, rng: rand.New(rand.NewPCG(seed, 0))}
		k.dirs, err = mountCheckpoints(c.Nodes...)
		if err != nil {
			return err
		}
		const wipeEvery = 10
		for i := 1; i <= b.checkpointKillCount; i++ {
			if err := k.kill(i%wipeEvery == 0); err != nil {
				return fmt.Errorf("kill %d: %w", i, err)
			}
		}
		if err := awaitUpload(c, k.dirs[0]); err != nil {
			return err
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		lost := 0
		for _, name := range k.acknowledged {
			if !a.stored[name] && !a.intact(name) {
				lost++
			}
		}
		if a.get("latest") < k.newest {
			lost++
		}
		evidence := map[string]int{"kills": b.checkpointKillCount, "wipedDisks": b.checkpointKillCount / wipeEvery,
			"saves": k.steps, "acknowledged": len(k.acknowledged), "bucketChanges": a.changes}
		b.emit("acknowledged_files_lost", []float64{float64(lost)}, evidence, "files that never reached the bucket intact; target 0")
		b.emit("broken_checkpoints", []float64{float64(a.broken)}, evidence, "bucket changes after which the newest checkpoint did not load; target 0")
		if lost+a.broken > 0 || len(k.acknowledged) < b.checkpointKillCount {
			return errors.New("files were lost, or too few were saved")
		}
		return nil
	})
}
