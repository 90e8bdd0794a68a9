package sim
import ("testing";"fmt")
func TestZZ(t *testing.T) {
 first:=uint64(envInt("F",0))
 for i:=range uint64(envInt("N",60)) { s:=Document|SyncTasks|(first+i); if i%5==4 {s|=Moved}
  if r:=Run(s,false); r.Violation!=nil { fmt.Println(s, r.Violation) } }
}
