package config

import (
	"errors"
	"strconv"
	"strings"
)

// A Floor is free space to leave on a file system: a size, or a percentage such as 10%. At most one
// field is set.
type Floor struct {
	Bytes   Bytes
	Percent float64 // of the file system's size, from 0 to less than 100
}

// defaultFloorPercent is the default floor. It also applies to inodes if the floor is a size.
const defaultFloorPercent = 5

// UnmarshalText implements [encoding.TextUnmarshaler].
func (f *Floor) UnmarshalText(text []byte) error {
	number, proportional := strings.CutSuffix(string(text), "%")
	if !proportional {
		var size Bytes
		if err := size.UnmarshalText(text); err != nil {
			return err
		}
		*f = Floor{Bytes: size}
		return nil
	}
	percent, err := strconv.ParseFloat(number, 64)
	if err != nil || !(percent >= 0 && percent < 100) { // the negation also rejects NaN
		return errors.New("is not a percentage below 100; use a value like 10% or 50Gi")
	}
	*f = Floor{Percent: percent}
	return nil
}

func (f Floor) String() string {
	if f.Percent > 0 {
		return strconv.FormatFloat(f.Percent, 'f', -1, 64) + "%"
	}
	return f.Bytes.String()
}

// BytesOf returns the bytes to leave free on a file system of totalBytes.
func (f Floor) BytesOf(totalBytes int64) int64 {
	return max(int64(f.Bytes), int64(float64(totalBytes)*f.Percent/100))
}

// InodePercent returns the percentage of a file system's inodes to leave free.
func (f Floor) InodePercent() float64 {
	if f.Bytes > 0 {
		return defaultFloorPercent
	}
	return f.Percent
}
