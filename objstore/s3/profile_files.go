package s3

import (
	"fmt"
	"os"
	"regexp"

	"golang.org/x/sys/unix"
)

// The AWS CLI reads files whose lines end with CR alone. The SDK sees one long line in them, and takes only paths. It
// therefore gets the path of a converted copy, which is kept in memory because it may hold keys.

var loneCarriageReturn = regexp.MustCompile(`\r[^\r\n]`)

// withLineFeeds converts CR line ends to LF.
func withLineFeeds(text []byte) []byte {
	return loneCarriageReturn.ReplaceAllFunc(text, func(match []byte) []byte {
		return append([]byte{'\n'}, match[1:]...)
	})
}

// sdkFiles holds the paths at which the SDK can read the files of a profile, until close is called.
type sdkFiles struct {
	credentials, config []string
	copies              []*os.File
}

func (p profileLocation) openForSDK() (*sdkFiles, error) {
	files := new(sdkFiles)
	var err error
	files.credentials, err = files.add(p.credentialsFile)
	if err == nil {
		files.config, err = files.add(p.configFile)
	}
	if err != nil {
		files.close()
		return nil, fmt.Errorf("convert the CR line ends of %s: %w", p.files(), err)
	}
	return files, nil
}

// add returns the path for a file, in a list as the SDK takes it.
func (f *sdkFiles) add(path string) ([]string, error) {
	text, _ := os.ReadFile(path) // the SDK deals with a file that cannot be read
	if !loneCarriageReturn.Match(text) {
		return []string{path}, nil
	}
	fd, err := unix.MemfdCreate("aws-profile", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	converted := os.NewFile(uintptr(fd), path)
	f.copies = append(f.copies, converted)
	_, err = converted.Write(withLineFeeds(text))
	return []string{fmt.Sprintf("/proc/self/fd/%d", fd)}, err
}

func (f *sdkFiles) close() {
	for _, converted := range f.copies {
		_ = converted.Close() // it is only in memory
	}
}
