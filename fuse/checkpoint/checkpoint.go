// Package checkpoint knows the names of the files in which frameworks save models and checkpoints. The read path and
// the write path both use it. What follows from a name is up to them.
package checkpoint

import (
	"path"
	"slices"
	"strings"
)

// Each list holds patterns for the last element of a name, in the syntax of [path.Match], separated by spaces.
const (
	// Weights matches the files that hold tensors. Each pattern ends with a literal extension.
	Weights = "*.pt *.pth *.pth.tar *.ckpt *.safetensors *.distcp *model*.bin optimizer*.bin *.weights.h5 *.keras " +
		"*.nemo *.gguf"
	// Indexes matches the files that list the parts of a checkpoint.
	Indexes = ".metadata"
	// RankFiles matches those of the Weights that one rank saves, and that normally only the same rank loads. PyTorch's
	// distributed checkpoints and DeepSpeed use these names.
	RankFiles = "*.distcp *zero_pp_rank_*_optim_states.pt"
)

// weightsByExtension spares most names every match, because a mount asks several times for each small file.
var weightsByExtension = func() map[string][]string {
	patterns := make(map[string][]string)
	for p := range strings.FieldsSeq(Weights) {
		patterns[path.Ext(p)] = append(patterns[path.Ext(p)], p)
	}
	return patterns
}()

// HoldsWeights reports whether name matches one of the [Weights], as by [Match].
func HoldsWeights(name string) bool {
	patterns := weightsByExtension[plainExtension(name)]
	return slices.ContainsFunc(patterns, func(p string) bool { return Match(p, name) })
}

// Match reports whether the last element of name matches a pattern in the syntax of [path.Match]. For one of the
// [Weights], it ignores the case of the extension, and a number that follows it, as in "model.ckpt-500". A malformed
// pattern matches nothing.
func Match(pattern, name string) bool {
	base := path.Base(name)
	if ext := plainExtension(base); slices.Contains(weightsByExtension[ext], pattern) {
		base = strings.TrimSuffix(base, path.Ext(base)) + ext
	}
	matches, _ := path.Match(pattern, base)
	return matches
}

func plainExtension(name string) string {
	ext, _, _ := strings.Cut(strings.ToLower(path.Ext(name)), "-")
	return ext
}
