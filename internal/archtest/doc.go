// Package archtest checks the structure of the repository: the direction of imports, and the link
// between each documented guarantee and a test. It contains only tests.
package archtest
