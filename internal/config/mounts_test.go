package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestDeclaredMounts(t *testing.T) {
	r, err := Load(Inputs{File: fileOf(t, `
mounts:
  - uri: s3://data/a,b   # a comment
    dir: "/mnt/a b/"
    owner: 1001:2000
    options:
      writable: true
      fileMode: 0640
  - {uri: "s3://data/c", dir: /mnt/c}
`)})
	if err != nil || r.CheckNode() != nil {
		t.Fatal(err, r.CheckNode())
	}
	got := fmt.Sprintln(r.Mounts[0].URI, r.Mounts[0].Dir, r.Mounts[0].Attributes(), r.Mounts[1].Attributes())
	const want = "s3://data/a,b /mnt/a b map[allowOther:true dirMode:0770 fileMode:0640 gid:2000 uid:1001 writable:true] map[]\n"
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	f, _ := byKey("mounts")
	printed, _ := json.Marshal(f.texts(&r.Config))
	for _, in := range []Inputs{
		{File: fileOf(t, "mounts: "+string(printed))},
		{Environ: []string{"SHARDWELL_MOUNTS=[" + r.Values()["mounts"] + "]"}},
	} {
		if again, err := Load(in); err != nil || !reflect.DeepEqual(again.Mounts, r.Mounts) {
			t.Errorf("%+v: got %v, %v", in, again.Mounts, err)
		}
	}
}

func TestInvalidDeclaredMounts(t *testing.T) {
	const valid = `uri: "s3://b", dir: /a`
	for list, want := range map[string]string{
		"{" + valid + "}":                                     "begin each with a dash",
		"[s3://b]":                                            "is not a mapping",
		`[{uri: "s3://b"}]`:                                   "needs a dir",
		"[{dir: /a}]":                                         "the mount on /a",
		"[{" + valid + ", writable: true}]":                   `unknown key "writable"`,
		"[{" + valid + ", owner: alice}]":                     "is not UID",
		"[{" + valid + ", owner: 1, options: {uid: 2}}]":      "conflicts",
		"[{" + valid + ", options: [writable]}]":              "malformed",
		"[{" + valid + ", options: {writeable: true}}]":       `did you mean "writable"`,
		"[{" + valid + ", options: {memory: 1Gi}}]":           "whole node",
		"[{" + valid + `, options: {proxy: "http://a:b@c"}}]`: "password",
		"[{" + valid + "}, {" + valid + "/b}]":                "overlap",
		"[{" + valid + "}]\ncacheDir: [/a/cache]":             "would hide",
	} {
		if _, err := Load(Inputs{File: fileOf(t, "mounts: "+list)}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", list, err, want)
		}
	}
}
